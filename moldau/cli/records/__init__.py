"""The commands `moldau produce` and `moldau consume`."""

"""The commands `moldau doctor`, `check`, `debug bundle` and `bench`."""

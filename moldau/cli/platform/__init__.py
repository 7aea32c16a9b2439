"""`moldau up`, which runs all parts of a platform from one file, and `moldau init`, which writes such a project."""

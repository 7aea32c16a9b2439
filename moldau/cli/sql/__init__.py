"""`moldau sql`, and SQL files as stream programs."""

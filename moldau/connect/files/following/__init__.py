"""Follows the selected files, and turns their new bytes into blocks of lines."""

"""Finds the rotated and copied files of a log, and decides which of them have unread lines."""

"""Where the rotated and copied files of a log are, and which of them have unread lines."""

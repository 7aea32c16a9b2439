"""Process managers: their pure handlers, stored steps, commands and timeouts."""

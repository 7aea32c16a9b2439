"""Starts the log of a command that runs a part."""

from __future__ import annotations

from moldau.worker.command_messages import set_message_format
from moldau.worker.log_setup import chosen_format, set_up_fallback


def start_part_log() -> None:
    """Format log records from now on. If a format is chosen, print the command's own messages as log lines too.

    The command must still call `set_up_logging`, after it has imported any code of the user.
    """
    if form := chosen_format():
        set_message_format(form)
    set_up_fallback()

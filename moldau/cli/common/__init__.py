"""Options, output, errors and signal handling that the commands share."""

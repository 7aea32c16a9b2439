"""From blocks of lines to records: container formats, stack traces, and the records' values."""

"""The file source and the file sink, and the code that follows growing and rotating files.

The modules of this package share these terms:

- A key is the path of a log, such as `/var/log/app.log`. The log's rotated files have the same key.
- A rotation is a rotated file, such as `app.log.1`.
- A generation is one file's content from its first byte on. It survives a rename, and ends with a truncation.
- The head of a file or generation is its first bytes.
- A tracker holds the read state of one followed file.
- An olddir is a separate folder into which a log is rotated, as with logrotate's option of that name.
"""

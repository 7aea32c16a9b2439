"""The tamper-evident audit log of logins, denials and administrative changes.

Pure, except for `files.py`. `moldau.core.server.audit` decides what is logged about each request.
"""

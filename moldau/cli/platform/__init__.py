"""Implements `moldau up` and `moldau init`.

`up` runs all processes of a platform from one file. `init` writes a project with such a file.
"""

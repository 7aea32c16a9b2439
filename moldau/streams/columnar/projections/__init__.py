"""Decodes only the fields that a program reads into columns, for each format."""

"""Lets a database answer PostgreSQL's clients: it adds their catalog tables, functions and spellings."""

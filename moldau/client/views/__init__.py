"""Stores and reads the declarations of materialized views, and checks the programs that update the views."""

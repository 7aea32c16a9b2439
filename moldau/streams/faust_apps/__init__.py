"""Runs a `faust.App` unchanged and reads its tables, to ease migration. The engine never imports Faust."""

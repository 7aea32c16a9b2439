"""Runs a `faust.App` unchanged, to ease migration. The engine never imports Faust."""

"""Implements `Store.subscribe`: any number of subscribers share the connections and the fetches of one reader."""

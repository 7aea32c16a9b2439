"""The event store pages: the list of stores, and the event tabs of a topic's page."""

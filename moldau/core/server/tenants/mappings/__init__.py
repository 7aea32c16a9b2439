"""One declaration for each API that brokers serve. Every module here is imported when the first tenant connects."""

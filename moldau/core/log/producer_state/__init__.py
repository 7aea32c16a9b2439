"""Idempotent and transactional producers: sequences, markers and aborted transactions."""

"""Gives a tenant only its own part of the schemas at a mirror's source."""

"""Logs people in at an OpenID Connect provider, for the console and for `moldau login`."""

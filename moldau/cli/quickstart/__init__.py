"""The command `moldau quickstart`: a demo that streams and counts log files."""

"""The FileStreamSource connector, and the file follower that it shares with the quickstart."""

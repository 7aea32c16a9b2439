"""The FileStreamSource connector and its file follower."""

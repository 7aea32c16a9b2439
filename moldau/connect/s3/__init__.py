"""The sink for S3 and compatible object stores."""

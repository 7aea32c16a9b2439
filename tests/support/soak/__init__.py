"""The platform, the load and the measurements of the soak test."""

"""Workers that share connectors through Kafka Connect's config and status topics. See `herder` for the design."""

"""Where events are stored: a topic on Moldau or Apache Kafka, or memory. Events are opaque bytes here."""

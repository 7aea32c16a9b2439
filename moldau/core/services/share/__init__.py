"""Share groups in the broker: sessions, the leaders' share-partitions, and requests to the share coordinators."""

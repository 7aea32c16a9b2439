"""Sinks that send batches over HTTP: to any URL, to an OTLP receiver, and to Elasticsearch or OpenSearch."""

"""The sink for Elasticsearch and OpenSearch, with the settings of Confluent's connector."""

from __future__ import annotations

from moldau.connect.web.elasticsearch.sink import ElasticsearchSink

__all__ = ["ElasticsearchSink"]

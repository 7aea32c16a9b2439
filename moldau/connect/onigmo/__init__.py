"""Supports regular expressions in the syntax of Ruby's Onigmo, which Logstash and Fluent Bit use."""

"""The regular expressions of Logstash and Fluent Bit, whose engines have the syntax of Ruby's Onigmo."""

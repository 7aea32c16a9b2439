"""Sources that listen on the network: syslog, HTTP, OTLP and Fluent Forward."""

"""The commands for topics, consumer groups, transactions and declarative configuration."""

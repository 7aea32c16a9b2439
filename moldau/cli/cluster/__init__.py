"""The commands `moldau cluster` and `moldau reassign`: brokers, controllers, features and replicas."""

"""The commands that run a broker or work on its files: serve, config, storage, log, backup and restore."""

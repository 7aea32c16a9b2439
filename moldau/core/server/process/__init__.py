"""A broker as an operating system process: main loop, signals, systemd, and the multi-broker supervisor."""

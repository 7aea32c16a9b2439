"""KRaft, the consensus on the metadata log: a pure state machine, and a driver that does its I/O."""

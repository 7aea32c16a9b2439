"""Authentication, authorization and auditing as pure logic. Sockets, clocks and files are arguments."""

"""The command line in the test process, and fakes of the clients that it uses."""

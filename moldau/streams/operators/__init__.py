"""The stateful operators whose inputs are repartitioned: sessions, joins of streams, processors and others."""

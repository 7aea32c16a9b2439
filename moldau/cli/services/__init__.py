"""The commands that run or manage Connect, the console, the schema registry, streams and event stores."""

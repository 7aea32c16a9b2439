"""What the engine gives to the operators that it runs: their interface, stream time and error handling."""

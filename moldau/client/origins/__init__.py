"""The origins of derived topics: where they are stored, and how they are read and declared."""

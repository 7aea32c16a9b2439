"""RE2 regular expressions from clients, matched at a bounded cost."""

"""The child processes ("parts") of `moldau up`: what runs in them, and how the supervisor controls them."""

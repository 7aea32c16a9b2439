"""The parts of a node. Each owns its components and their state; `broker.py` starts and stops them in order."""

"""The pytest plugins of this test suite. `pyproject.toml` loads them."""

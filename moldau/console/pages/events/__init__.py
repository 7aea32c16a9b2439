"""The pages of event stores. All but their list are tabs of a topic."""

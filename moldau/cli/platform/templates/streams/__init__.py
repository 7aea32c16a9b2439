"""moldau/cli/platform/templates/streams"""

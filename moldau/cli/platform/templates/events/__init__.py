"""moldau/cli/platform/templates/events"""

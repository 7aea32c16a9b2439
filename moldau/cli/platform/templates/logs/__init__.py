"""moldau/cli/platform/templates/logs"""

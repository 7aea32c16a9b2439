"""moldau/cli/platform/templates"""

"""Reading records as log lines: their fields, searches and histograms."""

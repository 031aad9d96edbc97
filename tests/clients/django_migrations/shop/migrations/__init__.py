"""The schema history of the shop."""

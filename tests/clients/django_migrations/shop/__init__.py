"""A Django application with customers and their orders."""

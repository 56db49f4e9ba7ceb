"""What `interfaces.py` times, and the load on which it does."""

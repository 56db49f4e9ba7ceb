"""The parts of promises.py."""

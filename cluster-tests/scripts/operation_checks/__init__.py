"""The parts of operations.py."""

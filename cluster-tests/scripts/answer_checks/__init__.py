"""The parts of same_answers.py."""

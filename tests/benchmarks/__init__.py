"""The parts and cases of tests/speed.py."""

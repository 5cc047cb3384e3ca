"""The cases of tests/speed.py, which imports every module of this folder."""

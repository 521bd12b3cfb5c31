"""The version number of ringrun. The command and the wheels take it from the line below."""

__version__ = "0.8.0"

"""Builds what users install. This package is not installed itself.

source      the checkout and its version number
binaries    the command for each platform, its manual page and completions
wheels      a wheel with the command and the Python package
backend     the hooks that pip calls
release     the files of a release, for .ci/release
"""

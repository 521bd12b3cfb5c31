"""Installs ringrun in each way that docs/install.md describes, and trains with it outside the checkout."""

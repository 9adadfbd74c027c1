"""The steps of the demo. Each one acts on the federation and checks the result."""

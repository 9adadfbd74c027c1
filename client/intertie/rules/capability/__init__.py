"""What devices can do, as far as clients need it. `serverlib.rules.capability` has the rest."""

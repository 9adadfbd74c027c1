"""What tasks may spend: accounts, budgets, reservations, prices, and the quotas of projects."""

"""The service layer behind every front end: rights, budgets, relaying, and the admin protocol."""

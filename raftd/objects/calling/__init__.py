"""The caller's side of a method: decorators, retries, results and watches."""

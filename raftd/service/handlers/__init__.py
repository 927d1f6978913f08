"""The handlers of admin requests, one module for each subject."""

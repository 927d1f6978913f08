"""Programs for the interpreter of any release. They import nothing else of the tests."""

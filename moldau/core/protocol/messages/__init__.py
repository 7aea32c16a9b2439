"""One module per API: the declarations of its request and response, without behaviour.

A struct that related APIs have in common is declared once. The other modules re-export it.
"""

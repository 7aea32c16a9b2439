"""One module per API: the declarations of its request and response, without behaviour."""

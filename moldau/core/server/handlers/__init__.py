"""The request handlers, one file per API. The registry imports every module here; shared code is in `common`."""

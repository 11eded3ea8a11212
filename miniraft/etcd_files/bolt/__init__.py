"""A reader and a writer for bbolt's file format. They work on bytes and open no files."""

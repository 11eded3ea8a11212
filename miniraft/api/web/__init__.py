"""What a member serves over plain HTTP: the JSON gateway and the pages."""

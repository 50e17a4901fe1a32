"""Worker processes that parse untrusted documents, under limits and in fair shares."""

-- For local testing only; do not store a real password in this file.
ALTER ROLE walpost PASSWORD 'walpost';

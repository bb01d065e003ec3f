#!/bin/sh
if visit=$(timeout 10 wget -qO- "$DATABASE_URL"); then
  printf 'Content-Type: text/plain\r\n\r\nvisit %s, served by %s on %s\n' "$visit" "$(hostname)" "$NODE"
else
  printf 'Status: 503 Service Unavailable\r\n\r\nthe database does not respond\n'
fi

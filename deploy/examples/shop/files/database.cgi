#!/bin/sh
date >>/data/visits
printf 'Content-Type: text/plain\r\n\r\n'
wc -l </data/visits

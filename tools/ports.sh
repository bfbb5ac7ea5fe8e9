# free_ports COUNT: prints ports below those of outgoing connections, which the kernel gives to nobody while a server starts or is down.
# HIGHWATER_TEST_PORTS=FIRST-LAST chooses another range.
free_ports() {
  local port found=()
  for port in $(shuf -i "${HIGHWATER_TEST_PORTS:-10000-31999}"); do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || found+=("$port")
    [ ${#found[@]} -lt "$1" ] || break
  done
  echo "${found[@]}"
}

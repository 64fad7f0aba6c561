#!/bin/sh
# At an issuer, signs the grants of the release's pods and sets the mode of confinement: at each start,
# and when the ConfigMap beside this file changes. What the node refuses is tried again.
trap exit TERM
cd "${0%/*}" || exit

sign_grants() {
    for member in $members; do
        verge ctl grants set "${member%=*}" --role "${member#*=}" || return
    done
}

granted='' confined=''
while :; do
    read -r issuers <./issuers
    read -r members <./members
    read -r mode <./confinement
    case " $issuers " in *" $POD_NAME "*)
        if [ "$members" != "$granted" ] && sign_grants; then granted="$members"; fi
        if [ "$mode" != "$confined" ] && verge ctl confinement set --mode "$mode"; then confined="$mode"; fi
        ;;
    esac
    sleep 5 &
    wait
done
